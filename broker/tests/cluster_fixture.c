/* cluster_fixture.c -- commits cluster commands for nodes that exist only in the metadata. */
#include "cluster_fixture.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

const int32_t cl_self[] = {SELF}, cl_second[] = {SECOND}, cl_self_second[] = {SELF, SECOND},
              cl_second_self[] = {SECOND, SELF};

/* Commit a command, which is given; while the node is down it hears of it at its next start. */
static void commit(struct fixture *fix, uint8_t *command, size_t len)
{
    struct sti_err err;
    uint64_t index;
    int rc = STI_OK;

    assert_non_null(command);
    if (fix->started) {
        rc = fake_metadata_commit(fix->fm, command, len, &index, &err);
    } else {
        fake_metadata_append(fix->fm, command, len);
    }

    free(command);
    assert_int_equal(rc, STI_OK);
}

void cl_join(struct fixture *fix, int32_t id)
{
    const struct catalog_node node = {.id = id,
                                      .disk_id = {(uint8_t)id},
                                      .incarnation = 100 + (uint64_t)id,
                                      .level = CATALOG_LEVEL,
                                      .address = "",
                                      .rack = "",
                                      .version = ""};
    const struct catalog_register reg = {.node = &node};
    size_t len = 0;
    uint8_t *command = catalog_encode_register(&reg, &len);
    commit(fix, command, len);
}

void cl_start_alone(struct fixture *fix)
{
    fix->fm->vtable.iface.caps |= STI_METADATA_REPLICATED;
    fix->conf.cluster.session_timeout_ms = 1000000;
    fix->node.incarnation = 100 + SELF;
    fix_start(fix);
    fix_wait_serving(fix);
}

void cl_start(struct fixture *fix)
{
    bool first = !fix->provided;

    cl_start_alone(fix);
    for (int32_t id = SECOND; first && id <= NODES; id++) {
        cl_join(fix, id);
    }
}

void cl_restart(struct fixture *fix)
{
    fix_stop(fix);
    cl_start(fix);
}

void cl_create(struct fixture *fix, const char *name, const int32_t *nodes, int32_t count)
{
    const struct catalog_create create = {.name = name,
                                          .id = (const uint8_t *)"0123456789abcdef",
                                          .partitions = count,
                                          .replication = 1,
                                          .replicas = nodes};
    size_t len = 0;
    uint8_t *command = catalog_encode_create(&create, &len);

    commit(fix, command, len);
    fix_wait_idle(fix);
}

static struct catalog_partition last; /* that was agreed, also while the node is down */

struct catalog_partition cl_agreed(struct fixture *fix, uint8_t id[16])
{
    static uint8_t last_id[16];

    if (fix->started) {
        struct broker *broker = fix->self;
        const struct catalog_image *image = catalog_get(broker->catalog);
        const struct catalog_topic *topic = catalog_find(image, "t");
        last = topic->partitions[0];
        memcpy(last_id, topic->id, sizeof last_id);
        catalog_unref(image);
    }

    memcpy(id, last_id, sizeof last_id);
    return last;
}

/* Report the sync of a replica of t-0. The report may be refused: the broker reports too. */
static void report_sync(struct fixture *fix, int32_t node, int32_t partition_epoch)
{
    uint8_t id[16];
    (void)cl_agreed(fix, id);
    const struct catalog_report row = {.id = id,
                                       .partition_epoch = partition_epoch,
                                       .node = node,
                                       .incarnation = 100 + (uint64_t)node};
    struct sti_err err;
    uint64_t index;
    size_t len = 0;

    uint8_t *command = catalog_encode_synced(&row, 1, &len);
    if (fix->started) {
        (void)fake_metadata_commit(fix->fm, command, len, &index, &err);
    } else {
        fake_metadata_append(fix->fm, command, len);
    }
    free(command);
}

/* Let the nodes report in turn, until no move of t-0 waits for a sync. */
static void report_syncs(struct fixture *fix)
{
    uint8_t id[16];
    for (int32_t turn = 0; fix->started && cl_agreed(fix, id).syncing != 0; turn++) {
        assert_true(turn < NODES * NODES);
        report_sync(fix, SELF + turn % NODES, last.epoch);
    }
}

void cl_move(struct fixture *fix, const int32_t *replicas, uint32_t count)
{
    uint8_t id[16];
    struct catalog_partition now = cl_agreed(fix, id);
    const struct catalog_move row = {
        .id = id, .partition_epoch = now.epoch, .replicas = replicas, .replica_count = count};
    size_t len = 0;
    uint8_t *command = catalog_encode_reassign(&row, 1, &len);

    commit(fix, command, len);
    report_syncs(fix);
    for (uint32_t i = 0; !fix->started && i < count; i++) {
        report_sync(fix, replicas[i], now.epoch + 1 + (int32_t)i);
    }
    last.leader_epoch++; /* a new replica begins a new epoch */
}

void cl_change_isr(struct fixture *fix, const int32_t *nodes, uint32_t count)
{
    uint8_t id[16];
    struct catalog_partition now = cl_agreed(fix, id);
    const struct catalog_isr row = {.id = id,
                                    .partition_epoch = now.epoch,
                                    .leader_epoch = now.leader_epoch,
                                    .nodes = nodes,
                                    .count = count};
    size_t len = 0;
    uint8_t *command = catalog_encode_isr(&row, 1, &len);
    commit(fix, command, len);
}

void cl_in_sync(struct fixture *fix, const int32_t *nodes, uint32_t count)
{
    cl_change_isr(fix, nodes, count);
    report_syncs(fix);
}

void cl_elect(struct fixture *fix, int32_t node)
{
    uint8_t id[16];
    const struct catalog_elect row = {
        .id = id, .partition_epoch = cl_agreed(fix, id).epoch, .leader = node};
    size_t len = 0;
    uint8_t *command = catalog_encode_elect(&row, 1, 0, &len);
    commit(fix, command, len);
}

void cl_fence(struct fixture *fix, int32_t node)
{
    size_t len = 0;
    uint8_t *command = catalog_encode_node(node, 0, CATALOG_FENCE, 0, &len);
    commit(fix, command, len);
}

void cl_wait_leader(struct fixture *fix, int32_t leader)
{
    const struct timespec moment = {.tv_nsec = 100000};
    int32_t now = -1;
    for (int i = 0; now != leader && i < FIX_PATIENCE_S * 10000; i++) {
        uint8_t id[16];
        now = cl_agreed(fix, id).leader;
        nanosleep(&moment, NULL);
    }
    assert_int_equal(now, leader);
}
