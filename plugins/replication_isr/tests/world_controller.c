/* world_controller.c -- the fake controller: elections, fencing, and changes of the ISR. */
#include "world_internal.h"

/* Deliver the current cluster state to a node. */
static void image(struct world *w, struct later *later)
{
    struct process *p = later->process;
    struct sti_replication_node rows[WORLD_NODES_MAX];
    const struct sti_replication_node *nodes[WORLD_NODES_MAX];
    uint32_t count = 0;

    if (w->processes[p->node] != p) {
        return;
    }

    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            rows[count] = (struct sti_replication_node){.struct_size = sizeof rows[count],
                                                        .node_id = i + 1,
                                                        .address = addresses[i],
                                                        .incarnation = w->incarnations[i],
                                                        .up = w->up[i]};
            nodes[count] = &rows[count];
            count++;
        }
    }

    REPLICATION->nodes(p->isr, nodes, count);
    for (int i = 0; i < w->conf.partitions; i++) {
        broker_refresh_role(&p->replicas[i]);
    }
}

void controller_publish(struct world *w)
{
    for (int i = 0; i < w->conf.nodes; i++) {
        if (w->processes[i] != NULL) {
            world_after(w, 200 + world_random(w, w->conf.unsteady ? 20 * MS : 1000),
                        (struct later){.run = image, .process = w->processes[i]});
        }
    }
}

void controller_elect(struct world *w, int partition)
{
    struct agreed *agreed = &w->agreed[partition];
    for (int i = 0; i < w->conf.nodes; i++) {
        int node = (partition + i) % w->conf.nodes;
        if ((agreed->isr >> node & 1u) != 0 && w->up[node]) {
            agreed->leader = node;
            agreed->leader_epoch++;
            agreed->epoch++;
            return;
        }
    }
}

void world_elect(struct world *w, int partition, int leader)
{
    struct agreed *agreed = &w->agreed[partition];

    assert_true((agreed->isr >> leader & 1u) != 0);
    agreed->leader = leader;
    agreed->leader_epoch++;
    agreed->epoch++;
    controller_publish(w);
}

void world_fence(struct world *w, int node)
{
    w->up[node] = false;
    for (int i = 0; i < w->conf.partitions; i++) {
        struct agreed *agreed = &w->agreed[i];
        uint32_t others = agreed->isr & ~(1u << node);
        if (others != 0 && others != agreed->isr) {
            agreed->isr = others;
            agreed->epoch++;
        }

        if (agreed->leader == node) {
            agreed->leader = -1;
            agreed->epoch++;
            controller_elect(w, i);
        }
    }

    controller_publish(w);
}

void world_unfence(struct world *w, int node)
{
    w->up[node] = true;
    for (int i = 0; i < w->conf.partitions; i++) {
        if (w->agreed[i].leader < 0) {
            controller_elect(w, i);
        }
    }
    controller_publish(w);
}

/* Report the outcome to the proposer. */
static void isr_outcome(struct world *w, struct later *later)
{
    if (w->processes[later->process->node] == later->process) {
        later->op->done(later->op, later->status, NULL);
    } else { /* keep it reachable, for the leak checker */
        later->op->user = later->process->ops;
        later->process->ops = later->op;
    }
}

static int isr_apply(struct world *w, const struct later *later)
{
    struct agreed *agreed = &w->agreed[later->partition];
    const struct sti_isr_change *op = later->op;
    uint32_t isr = 0;

    if (op->partition_epoch != agreed->epoch) {
        return STI_E_STALE_EPOCH;
    }
    if (agreed->leader != later->process->node) {
        return STI_E_NOT_LEADER;
    }

    for (uint32_t i = 0; i < op->isr_count; i++) {
        int node = op->isr[i] - 1;
        bool joins = (agreed->isr >> node & 1u) == 0;
        if (op->incarnations[i] != w->incarnations[node] || (joins && !w->up[node])) {
            return STI_E_INVALID_ARGUMENT;
        }
        isr |= 1u << node;
    }

    assert_true((isr >> agreed->leader & 1u) != 0 && isr != agreed->isr);
    agreed->isr = isr;
    agreed->excused &= isr;
    agreed->epoch++;
    w->isr_changes++;
    broker_check_members(w, later->partition);
    controller_publish(w);
    return STI_OK;
}

static void isr_propose(struct world *w, struct later *later)
{
    uint32_t draw = w->conf.unsteady ? world_random(w, 10) : 9;
    bool lives = w->processes[later->process->node] == later->process;
    int status = draw == 0 || !lives || w->deaf ? STI_E_TIMED_OUT : isr_apply(w, later);

    world_after(w, 100 + world_random(w, w->conf.unsteady ? 50 * MS : 1000),
                (struct later){.run = isr_outcome,
                               .process = later->process,
                               .op = later->op,
                               .status = draw == 1 ? STI_E_TIMED_OUT : status});
}

int controller_change_isr(void *ctx, struct sti_isr_change *op)
{
    struct replica *r = ctx;
    struct world *w = r->process->world;

    assert_non_null(r->repl);
    if (op->partition_epoch != r->role.partition_epoch) {
        return STI_E_STALE_EPOCH;
    }

    world_after(
        w, 100 + world_random(w, w->conf.unsteady ? 50 * MS : 1000),
        (struct later){
            .run = isr_propose, .process = r->process, .partition = r->partition, .op = op});
    return STI_OK;
}
