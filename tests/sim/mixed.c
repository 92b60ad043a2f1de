/* mixed.c -- runs several scenarios in one cluster, with random faults between them.
 *
 * Each scenario then meets what the others leave behind: deleted records, replaced disks, old
 * epochs, and a recovered cluster.
 */
#include "sim.h"

#include <stdcountof.h>

enum {
    SCENARIOS_RUN = 2,
    FAULTS_US = 4000000,
    SLOW_LINK_MIN = 20000,        /* bytes per second */
    RESPONSE_BYTES_MAX = 4 << 20, /* of replication_isr on a slow link */
    STEP_US = 50000,
    STEPS_MAX = 1200,
    HEALTHY_STEPS = 10
};

/* The links become fast again, because an empty replica cannot overtake the producers otherwise.
 * A message in transit stays slow, so the time for the recovery starts when it must have
 * arrived. */
static void random_faults(struct sim *sim)
{
    if (sim_chance(sim, 3)) {
        uint64_t rate = SLOW_LINK_MIN + sim_random(sim, 2 * SLOW_LINK_MIN);
        sim_network_limit(sim, rate);
        sim->slow_until_us = virtual_host_now_us(sim->vh) + FAULTS_US +
                             RESPONSE_BYTES_MAX * UINT64_C(1000000) / rate;
    }

    sim_faults_start(sim);
    virtual_host_run(sim->vh, FAULTS_US);
    sim_faults_heal(sim);
    sim_network_limit(sim, 0);
}

static void wait_healthy(struct sim *sim)
{
    for (int step = 0, healthy_steps = 0; healthy_steps < HEALTHY_STEPS;) {
        const char *problem = sim_nodes_problem(sim);
        if (problem != NULL && step >= STEPS_MAX) {
            (void)sim_history_settled(sim, true);
            sim_fail(sim, "between two scenarios %s", problem);
        }

        healthy_steps = problem == NULL ? healthy_steps + 1 : 0;
        step += virtual_host_now_us(sim->vh) < sim->slow_until_us ? 0 : 1;
        virtual_host_run(sim->vh, STEP_US);
    }
}

static void gray_fault(struct sim *sim)
{
    sim_gray_run(sim, sim_chance(sim, 2) ? SIM_GRAY_DISK : SIM_GRAY_FIREWALL);
}

void sim_faults_mixed(struct sim *sim)
{
    void (*left[])(struct sim *) = {sim_faults_restore, sim_faults_recover, sim_faults_members,
                                    gray_fault};
    uint64_t left_count = countof(left);
    for (int i = 0; i < SCENARIOS_RUN; i++) {
        uint64_t chosen = sim_random(sim, left_count);
        wait_healthy(sim);
        left[chosen](sim);
        left[chosen] = left[--left_count];
        random_faults(sim);
    }
}
