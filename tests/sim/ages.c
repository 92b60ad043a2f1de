/* ages.c -- the scenario --ages: records and offsets are kept for their retention time, and no longer.
 *
 * A producer writes records that are on time, a month old, years ahead, or stamped by the clock of
 * the machines. After each record, a new group commits an offset. Between them, machines boot with
 * wrong clocks, lose power and restart, and the partition moves to other machines. The simulation
 * knows the true time, and judges each deletion by it.
 *
 * Two faults are left out, because no node can tell them from time that has passed: a clock that
 * stays ahead beyond the pause, and one that is corrected while the node is off or just before.
 */
#include <stdio.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/partition.h"
#include "sim.h"
#include "streamit/minmax.h"

#define SECOND_US INT64_C(1000000)
#define DAY_US    (86400 * SECOND_US)

enum {
    RETENTION_US = 40000000,
    PAUSE_US = 4000000,   /* after a jump of the clock */
    NOTED_US = 7000000,   /* a check of retention, and the delay of the note */
    OVERDUE_US = 8000000, /* two checks, a pause, and the commit of a manifest */
    STEP_US = 100000,
    WAIT_US = 60000000,
    FAULTS = 6,
    WRITES_MAX = 64
};

const char *const sim_ages_options[] = {"retention_ms=40s",
                                        "offsets_retention_ms=40s",
                                        "retention_check_interval_ms=1000",
                                        "retention_clock_settle_ms=4s",
                                        "message_timestamp_after_max_ms=100000d",
                                        NULL};

static struct write {
    int64_t offset;
    int64_t sent_us;   /* it cannot have arrived earlier */
    int64_t counts_us; /* the latest time from which the cluster may count its age */
    int64_t marked_us; /* 0, or the end of a pause, before which it cannot get a right mark */
    int64_t commit_us; /* its group cannot have committed earlier */
    bool has_no_time;  /* its timestamp is before 1973, so storage reports when it has got it */
} writes[WRITES_MAX];
static int write_count;

static int64_t now_us(const struct sim *sim)
{
    return (int64_t)virtual_host_now_us(sim->vh);
}

/* ---- the invariants -------------------------------------------------------------------------- */

/* The highest log start of any running machine. */
static int64_t log_start(struct sim *sim)
{
    int64_t start = 0;

    for (int32_t n = 0; n < sim->node_count; n++) {
        struct broker *broker = sim->nodes[n].broker;
        const struct catalog_image *image = broker != NULL ? broker->catalog->image : NULL;
        const struct catalog_topic *topic = image != NULL ? catalog_find(image, SIM_TOPIC) : NULL;
        struct broker_partition *part;

        if (topic != NULL && sim->tiered) {
            start = MAX(start, topic->remotes != NULL ? topic->remotes[0].start : 0);
        } else if (topic != NULL &&
                   broker_lookup(broker, SIM_TOPIC, topic->id, 0, &part, NULL) == STI_OK) {
            start = MAX(start, broker_log_start(part));
            broker_partition_unref(part);
        }
    }
    return start;
}

static void check_none_early(struct sim *sim)
{
    int64_t start = log_start(sim);

    for (int i = 0; i < write_count && writes[i].offset < start; i++) {
        int64_t age_us = now_us(sim) - writes[i].sent_us;
        if (age_us < RETENTION_US) {
            sim_fail(sim, "offset %lld is deleted %.1f s after it arrived",
                     (long long)writes[i].offset, (double)age_us / 1e6);
        }
    }
}

/* Only while the clocks are right, and all machines have served for OVERDUE_US. */
static void check_none_overdue(struct sim *sim)
{
    int64_t start = log_start(sim);
    int64_t counts_us = 0; /* a record also waits for all before it */

    for (int i = 0; i < write_count; i++) {
        counts_us = MAX(counts_us, writes[i].counts_us);
        int64_t age_us = now_us(sim) - counts_us;
        if (writes[i].offset >= start && age_us > RETENTION_US + OVERDUE_US) {
            sim_fail(sim, "offset %lld is still kept %.1f s after it arrived",
                     (long long)writes[i].offset, (double)age_us / 1e6);
        }
    }
}

static void run(struct sim *sim, int64_t us)
{
    for (int64_t end_us = now_us(sim) + us; now_us(sim) < end_us;) {
        virtual_host_run(sim->vh, STEP_US);
        check_none_early(sim);
    }
}

static void on_called(struct sti_group_call *call)
{
    *(bool *)call->user = true;
}

/* Commit or read the offset of the group of a write, on whichever node coordinates it. */
static int64_t group_call(struct sim *sim, int32_t operation, int write)
{
    char group[16];
    (void)snprintf(group, sizeof group, "group-%d", write);

    for (int32_t attempt = 0; attempt < WAIT_US / STEP_US; attempt++) {
        bool done = false;
        struct sti_group_row row = {.struct_size = sizeof row,
                                    .topic = SIM_TOPIC,
                                    .offset = writes[write].offset,
                                    .last_epoch = -1};
        struct sti_group_row *rows[] = {&row};
        struct sti_group_call call = {.struct_size = sizeof call,
                                      .operation = operation,
                                      .group = group,
                                      .member_id = "",
                                      .member_epoch = -1,
                                      .flags = STI_GROUP_KAFKA,
                                      .rows = rows,
                                      .row_count = 1,
                                      .done = on_called,
                                      .user = &done};

        void *broker = sim->nodes[attempt % sim->node_count].broker;
        if (sim_broker->group_call(broker, &call, &call.err) == STI_OK) {
            while (!done) {
                virtual_host_run(sim->vh, 1000);
            }
            if (call.status == STI_OK && row.status == STI_OK) {
                return row.offset;
            }
        }
        run(sim, attempt < sim->node_count ? 0 : STEP_US);
    }
    sim_fail(sim, "no node serves %s", group);
}

static void check_offsets(struct sim *sim)
{
    for (int i = 0; i < write_count; i++) {
        int64_t offset = group_call(sim, STI_GROUP_OFFSETS, i);
        int64_t age_us = now_us(sim) - writes[i].commit_us;
        if (offset != writes[i].offset && age_us < RETENTION_US) {
            sim_fail(sim, "the offset of group-%d is deleted %.1f s after its commit", i,
                     (double)age_us / 1e6);
        }
        if (offset != writes[i].offset && writes[i].offset >= log_start(sim)) {
            sim_fail(sim, "the offset of group-%d is deleted, but the topic has that position", i);
        }
    }
}

/* ---- the producer and the faults ------------------------------------------------------------- */

/* Write one or two segments. */
static void produce(struct sim *sim)
{
    for (uint64_t left = 1 + sim_random(sim, 2); left > 0; left--) {
        struct write *write = &writes[write_count];
        int64_t behind_us = MAX(-sim->nodes[0].clock_us, 0);

        sim->timestamp_lag_ms = (behind_us + (sim_chance(sim, 2) ? 30 * DAY_US : 0)) / 1000;
        if (sim_chance(sim, 5)) {
            sim->timestamp_lag_ms = -3650 * DAY_US / 1000;
        }

        write->has_no_time = sti_now_ms(sim->host) - sim->timestamp_lag_ms < STI_TIMESTAMP_MS_MIN;
        write->sent_us = now_us(sim);
        write->offset = sim_topic_fill(sim, SIM_TOPIC, STI_ACKS_QUORUM, 1);
        write->counts_us = write->commit_us = now_us(sim);
        (void)group_call(sim, STI_GROUP_COMMIT, write_count++);

        /* One mark covers all that has arrived between two checks. */
        run(sim, SECOND_US + (int64_t)sim_random(sim, 2 * SECOND_US));
    }
}

/* Step the clocks of the first `count` machines to an error of `us`. */
static void clocks_set(struct sim *sim, int32_t count, int64_t us)
{
    sim_note(sim, "%d clocks are wrong by %lld s", (int)count, (long long)(us / SECOND_US));
    for (struct sim_node *node = sim->nodes; node < sim->nodes + count; node++) {
        if (node->process != NULL) {
            virtual_node_clock_jump(node->process, us - node->clock_us);
        }
        node->clock_us = us;
    }
}

/* Cut the power of the first `count` machines, and start them with clocks that are wrong by `us`. */
static void reboot(struct sim *sim, int32_t count, int64_t us)
{
    int64_t cut_us = now_us(sim);

    for (int32_t n = 0; n < count; n++) {
        sim_node_kill(&sim->nodes[n], /* power */ true);
    }

    clocks_set(sim, count, us);
    for (int32_t n = 0; n < count; n++) {
        sim_node_boot(&sim->nodes[n]);
    }

    /* Records whose marks are lost get new ones, when the nodes have opened their logs. */
    sim_expect(sim, sim_nodes_serve, WAIT_US, "a node does not start");
    for (int i = 0; i < write_count; i++) {
        if (MAX(writes[i].counts_us, writes[i].marked_us) > cut_us - NOTED_US) {
            writes[i].counts_us = now_us(sim) + 2 * SECOND_US;
        }
    }
}

static bool is_healthy(struct sim *sim)
{
    return sim_node_all_in_sync(&sim->nodes[0]);
}

static void boot_behind(struct sim *sim, int32_t count)
{
    int64_t true_us = sti_now_ms(sim->host) * 1000;

    /* Stamps of two boots at the same wrong time would both count from the later one. */
    reboot(sim, count, sim_chance(sim, 2) ? -10 * DAY_US : (40 + write_count) * DAY_US - true_us);
    produce(sim);
    run(sim, (int64_t)sim_random(sim, 2 * PAUSE_US));
    produce(sim);
    clocks_set(sim, count, 0);
    run(sim, NOTED_US);
}

static void boot_ahead(struct sim *sim, int32_t count)
{
    int64_t cut_us = now_us(sim);

    reboot(sim, count, 365 * DAY_US);
    run(sim, (int64_t)sim_random(sim, PAUSE_US / 2));
    clocks_set(sim, count, 0);

    /* The marks that replace the lost ones are a year ahead, until the correction is trusted. */
    for (int i = 0; i < write_count; i++) {
        if (writes[i].counts_us > cut_us) {
            writes[i].marked_us = now_us(sim) + PAUSE_US;
        }
    }
}

/* Move the partition to the two machines that do not have it. */
static void move(struct sim *sim)
{
    uint32_t others = 0;

    sim_expect(sim, is_healthy, WAIT_US, "the replicas do not catch up");
    for (int32_t n = 0; n < sim->node_count; n++) {
        others |= sim_node_is_replica(&sim->nodes[n], SIM_TOPIC, 0) ? 0 : 2u << n;
    }

    sim_topic_move(sim, SIM_TOPIC, others);
    for (int i = 0; i < write_count; i++) {
        if (writes[i].has_no_time && writes[i].offset >= log_start(sim)) {
            writes[i].counts_us = now_us(sim) + 2 * SECOND_US;
        }
    }

    produce(sim);
    run(sim, NOTED_US);
}

static void disturb(struct sim *sim)
{
    int32_t count = sim_chance(sim, 3) ? 1 : sim->node_count;
    uint64_t kind = sim_random(sim, sim->node_count > 1 ? 4 : 3);

    if (kind == 0) {
        reboot(sim, count, 0);
    } else if (kind == 1) {
        boot_behind(sim, count);
    } else if (kind == 2) {
        boot_ahead(sim, count);
    } else {
        move(sim);
    }
}

int64_t sim_ages_run(struct sim *sim)
{
    const struct sti_config_entry segments = {.key = "segment.bytes", .value = "16k"};
    const struct sti_config_entry *config[1 + SIM_TIER_SETTINGS] = {&segments};

    for (int i = 0; i < SIM_TIER_SETTINGS; i++) {
        config[1 + i] = &sim->tier_settings[i];
    }

    if (sim->node_count > 1) {
        sim_zones_form(sim);
    }
    sim_topic_create(sim, SIM_TOPIC, config, sim->tiered ? 1 + SIM_TIER_SETTINGS : 1);

    for (int i = 0; i < FAULTS; i++) {
        produce(sim);
        disturb(sim);
        run(sim, OVERDUE_US);
        check_none_overdue(sim);
        check_offsets(sim);
    }

    for (int64_t us = 0; us < RETENTION_US + OVERDUE_US; us += SECOND_US) {
        run(sim, SECOND_US);
        check_none_overdue(sim);
    }

    run(sim, OVERDUE_US); /* a round of the lag finds that the position is gone */
    if (group_call(sim, STI_GROUP_OFFSETS, write_count - 1) >= 0) {
        sim_fail(sim, "the offset of an unused group does not expire");
    }
    return log_start(sim);
}
