/* racks.c -- the scenario --racks: each machine has a rack of its own, and consumers name one.
 *
 * The clients check the records that they get, as in the other scenarios. This file compares what
 * followers serve with the state of their leaders.
 */
#include "broker/cluster/cluster.h"
#include "broker/partition/partition.h"
#include "transactions/txn.h"

#define RACK_OPTION "rack="

static const char *const options[SIM_NODES_MAX] = {
    RACK_OPTION "a", RACK_OPTION "b", RACK_OPTION "c", RACK_OPTION "d", RACK_OPTION "e"};
static struct sim *racked; /* NULL in other scenarios */
/* The highest values that any leader of a partition has had. */
static struct led {
    int64_t watermark;
    int32_t epoch;
} led[SIMTXN_LOGS][SIM_PARTITIONS_MAX];

const char *sim_rack_option(const struct sim_node *node)
{
    return options[node->id - 1];
}

static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    (void)self;
    (void)err;

    out->host = "sim";
    out->port = 9092;
    return STI_OK;
}

void sim_racks_started(struct sim *sim, struct virtual_node *process, void *broker)
{
    static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                             .major = STI_TRANSPORT_MAJOR,
                                                             .id = STI_TRANSPORT_ID},
                                                   .endpoint = endpoint};

    racked = sim;
    virtual_node_provide(process, "sim", &transport.iface, sim);
    broker_listeners_publish(broker);
}

const char *sim_rack_of(const struct sim *sim, uint32_t client)
{
    return sim->racks
               ? options[(sim->seed + client) % (uint32_t)sim->node_count] + strlen(RACK_OPTION)
               : NULL;
}

static struct led *led_of(const char *topic, int32_t partition)
{
    int log = 0;
    while (log < SIMTXN_LOGS - 1 && strcmp(simtxn_partitions[log].topic, topic) != 0) {
        log++;
    }
    return &led[log][partition];
}

SIM_WRAP(void, broker_set_high_watermark, void *ctx, uint32_t generation, int64_t offset,
         int32_t replicas, int32_t synced)
{
    const struct broker_partition *part = ctx;
    if (racked != NULL && part->leads && !sti_topic_is_internal(part->topic)) {
        int64_t *highest = &led_of(part->topic, part->index)->watermark;
        *highest = MAX(*highest, offset);
    }
    if (part->leads) {
        sim_gateway_watermark(part->topic, part->index, part->role->leader_epoch, offset);
    }
    __real_broker_set_high_watermark(ctx, generation, offset, replicas, synced);
}

SIM_WRAP(void, broker_replication_notify, struct broker_partition *part)
{
    if (racked != NULL && part->leads && !sti_topic_is_internal(part->topic)) {
        int32_t *highest = &led_of(part->topic, part->index)->epoch;
        *highest = MAX(*highest, part->role->leader_epoch);
    }
    __real_broker_replication_notify(part);
}

/* Get the state of a machine's replica.
 * @return false unless it is online, and leads in the row's epoch */
static bool leads(const struct sim_node *node, const struct sti_fetch_row *row,
                  struct broker_partition_snapshot *out)
{
    struct broker_partition *part;
    if (node->broker == NULL || broker_lookup(node->broker, row->topic, row->topic_id,
                                              row->partition, &part, NULL) != STI_OK) {
        return false;
    }

    *out = broker_partition_snapshot(part);
    broker_partition_unref(part);
    return out->leads && out->leader_epoch == row->current_leader_epoch &&
           out->state == BROKER_PART_ONLINE;
}

/* If a follower has compared its log, its leader has begun the epoch, and has all its records. */
SIM_WRAP(int, broker_readable_range, struct broker_partition *part, struct broker_reader *reader,
         struct sti_fetch_row *row, struct broker_range *range, struct sti_err *err)
{
    struct broker_partition_snapshot leader;
    int rc = __real_broker_readable_range(part, reader, row, range, err);
    if (rc != STI_OK || !reader->follows) {
        return rc;
    }
    if (row->current_leader_epoch > led_of(row->topic, row->partition)->epoch) {
        sim_fail(racked, "a follower serves %s-%d in epoch %d, which no leader has begun",
                 row->topic, (int)row->partition, (int)row->current_leader_epoch);
    }
    if (part->role->leader > 0 && leads(&racked->nodes[part->role->leader - 1], row, &leader) &&
        part->offsets.last_epoch < leader.leader_epoch && range->written_end > leader.written_end) {
        sim_fail(racked,
                 "a follower serves %s-%d with a log up to %lld, but its leader's ends at %lld",
                 row->topic, (int)row->partition, (long long)range->written_end,
                 (long long)leader.written_end);
    }
    return rc;
}

bool sim_racks_check(const struct sim_node *node, const struct sti_fetch_row *row)
{
    struct sim *sim = node->sim;
    struct broker_partition_snapshot own;

    if (!sim->racks || row->status != STI_OK) {
        return false;
    }

    sim->reached[SIM_REDIRECTS] += row->preferred_replica >= 0;
    if (leads(node, row, &own)) {
        return false;
    }

    int64_t watermark = led_of(row->topic, row->partition)->watermark;
    if (row->slice_count > 0 && row->next_offset > watermark) {
        sim_fail(sim, "follower %d shows %s-%d up to %lld, but the leader's high watermark is %lld",
                 (int)node->id, row->topic, (int)row->partition, (long long)row->next_offset,
                 (long long)watermark);
    }

    sim->reached[SIM_FOLLOWER_READS] += row->slice_count > 0;
    return true;
}
