/* between.c -- disturbs the calls between leaders and coordinators.
 *
 * The simulated network rarely lets one connection overtake another. Here the response to a
 * question is sometimes late, and markers sometimes arrive once more, as those of a call that has
 * timed out would. The linker redirects the two functions to this file (--wrap).
 *
 * In some seeds the nodes also get metadata late, so that deposed leaders and coordinators answer.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/transactions/transactions.h"
#include "lib/base/cursor.h"
#include "streamit/engine.h"
#include "txn.h"

enum {
    LATE_ODDS = 8,
    RESPONSE_US_MAX = 30000,
    MARKERS_US_MAX = 200000,
    LAG_US_MAX = 1000000,
    TIMEOUT_MS = 2000
};

static const struct sim *disturbed;

/* Delay the metadata of one node after the other, for less than a session. */
static void on_lag(struct sti_task *task)
{
    const struct sim *sim = disturbed;
    const struct sim_node *node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
    uint64_t until_us = sti_now_us(sim->host) + sim_random(sim, LAG_US_MAX);

    if (node->process != NULL) {
        virtual_node_hang_syncs(node->process, until_us);
    }

    sim->host->timer_arm(sim->host->ctx, STI_CONTAINER_OF(task, struct sti_timer, task),
                         until_us + 1);
}

void simtxn_disturb(const struct sim *sim)
{
    static struct sti_timer lag = {.task.run = on_lag};
    disturbed = sim;
    if (sim->node_count > 1 && sim_chance(sim, 2)) {
        on_lag(&lag.task);
    }
}

static void arm(const struct broker *broker, struct sti_timer *timer, uint64_t max_us)
{
    const struct sti_host *host = broker->host;
    host->timer_arm(host->ctx, timer, sti_now_us(host) + sim_random(disturbed, max_us));
}

struct late_response {
    struct sti_timer timer;
    struct broker *broker;
    struct broker_verification copy, *question;
};

static void response_arrives(struct sti_task *task)
{
    struct late_response *late = STI_CONTAINER_OF(task, struct late_response, timer.task);
    late->copy.done = late->question->done;
    *late->question = late->copy;
    late->question->done(late->question);
    free(late);
}

static void response_leaves(struct broker_verification *copy)
{
    struct late_response *late = STI_CONTAINER_OF(copy, struct late_response, copy);
    arm(late->broker, &late->timer, RESPONSE_US_MAX);
}

SIM_WRAP(void, broker_transactions_ask, struct broker *broker, struct broker_verification *question)
{
    if (disturbed != NULL && sim_chance(disturbed, LATE_ODDS)) {
        struct late_response *late = sim_alloc(sizeof *late);
        *late = (struct late_response){.timer.task.run = response_arrives,
                                       .broker = broker,
                                       .copy = *question,
                                       .question = question};
        question = &late->copy;
        question->done = response_leaves;
    }
    __real_broker_transactions_ask(broker, question);
}

struct late_markers {
    struct sti_timer timer;
    struct broker *broker;
    int32_t node_id;
    struct sti_peer_call call;
    uint8_t *bytes;
    struct sti_slice request;
};

static void markers_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct late_markers *late = STI_CONTAINER_OF(call, struct late_markers, call);
    (void)status;
    (void)err;
    free(late->bytes);
    free(late);
}

static void markers_leave(struct sti_task *task)
{
    struct late_markers *late = STI_CONTAINER_OF(task, struct late_markers, timer.task);
    late->call = (struct sti_peer_call){.struct_size = sizeof late->call,
                                        .timeout_ms = TIMEOUT_MS,
                                        .service = BROKER_CLUSTER_SERVICE,
                                        .method = "markers",
                                        .request = &late->request,
                                        .request_count = 1,
                                        .done = markers_done};
    if (disturbed->nodes[late->broker->host->node->node_id - 1].stopping ||
        broker_query_call(late->broker, late->node_id, &late->call) != STI_OK) {
        markers_done(&late->call, STI_E_UNAVAILABLE, NULL);
    }
}

SIM_WRAP(int, broker_query_call, struct broker *broker, int32_t node_id, struct sti_peer_call *call)
{
    if (disturbed != NULL && strcmp(call->method, "markers") == 0 &&
        sim_chance(disturbed, LATE_ODDS)) {
        struct late_markers *late = sim_alloc(sizeof *late);
        size_t len = 0;
        *late =
            (struct late_markers){.timer.task.run = markers_leave,
                                  .broker = broker,
                                  .node_id = node_id,
                                  .bytes = slices_join(call->request, call->request_count, &len)};
        late->request = sti_slice_borrow(late->bytes, len);
        arm(broker, &late->timer, MARKERS_US_MAX);
    }
    return __real_broker_query_call(broker, node_id, call);
}
