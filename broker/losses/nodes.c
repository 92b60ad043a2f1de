/* nodes.c -- puts a question to all nodes, and answers those of other nodes.
 *
 * A node that is fenced leads and coordinates nothing, so it is not asked. One that runs 0.7.0 does
 * not know the questions, and counts as one that has not answered.
 */
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/losses/internal.h"

enum { TIMEOUT_MS = 3000 };

static void count_here(struct broker *broker, const char *method,
                       const Streamit__Internal__LossRequest *request, loss_respond_fn *respond,
                       void *arg)
{
    if (strcmp(method, BROKER_LOG_LOSSES) == 0) {
        loss_logs_count(broker, request, respond, arg);
    } else {
        loss_readers_count(broker, request, respond, arg);
    }
}

/* ---- asking ---------------------------------------------------------------------------------- */

static void wait_end(struct loss_round *round)
{
    const struct sti_host *host = round->broker->host;
    if (atomic_fetch_sub(&round->waits, 1) == 1) {
        host->post(host->ctx, round->then);
    }
}

static void on_own_answer(void *arg, const Streamit__Internal__LossResponse *response)
{
    struct loss_round *round = arg;
    size_t len = 0;

    uint8_t *data = catalog_pack(&response->base, &len);
    if (data != NULL) {
        round->answers[0].response = streamit__internal__loss_response__unpack(NULL, len, data);
    }
    free(data);
    wait_end(round);
}

static void on_answer(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct loss_answer *answer = STI_CONTAINER_OF(call, struct loss_answer, call);
    (void)err;

    if (status == STI_OK) {
        answer->response = broker_peer_unpack(&streamit__internal__loss_response__descriptor,
                                              call->response, call->response_count);
    }
    wait_end(call->user);
}

void loss_round_start(struct loss_round *round, struct broker *broker, const char *method,
                      const Streamit__Internal__LossRequest *request, struct sti_task *then)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint32_t node_count = broker->clustered && image->nodes != NULL ? image->nodes->count : 0;

    loss_round_fini(round);
    round->broker = broker;
    round->then = then;
    round->answers = xcalloc(node_count + 1, sizeof *round->answers);
    round->count = 1;
    atomic_store(&round->waits, 1); /* for this node, which comes last */

    for (uint32_t i = 0; i < node_count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->fenced || node->id == broker->host->node->node_id) {
            continue;
        }

        struct sti_peer_call *call = &round->answers[round->count++].call;
        *call = (struct sti_peer_call){
            .method = method, .timeout_ms = TIMEOUT_MS, .done = on_answer, .user = round};
        atomic_fetch_add(&round->waits, 1);

        int rc = broker_query_send(broker, node->id, call, &request->base);
        if (rc != STI_OK) {
            on_answer(call, rc, NULL);
        }
    }

    catalog_unref(image);
    count_here(broker, method, request, on_own_answer, round);
}

void loss_round_fini(struct loss_round *round)
{
    for (uint32_t i = 0; i < round->count; i++) {
        streamit__internal__loss_response__free_unpacked(round->answers[i].response, NULL);
    }
    free(round->answers);
    round->answers = NULL;
    round->count = 0;
}

/* ---- answering ------------------------------------------------------------------------------- */

struct question {
    struct sti_task task;
    struct broker *broker;
    struct sti_peer_incoming *incoming;
    Streamit__Internal__LossRequest *request;
};

static bool rule_is_valid(const Streamit__Internal__LossRule *rule)
{
    size_t count = rule->n_ends;
    if (rule->topic_id.len != 16 || rule->n_starts != count || rule->n_cuts != count ||
        rule->n_scattered != count) {
        return false;
    }

    for (size_t i = 0; i < count; i++) {
        bool is_ordered = rule->starts[i] >= 0 && rule->starts[i] <= rule->cuts[i] &&
                          rule->cuts[i] <= rule->ends[i] && rule->scattered[i] >= 0;
        if (rule->ends[i] >= 0 && !is_ordered) {
            return false;
        }
    }
    return true;
}

static void question_free(struct question *question)
{
    struct sti_work *pending = question->broker->losses->pending;

    streamit__internal__loss_request__free_unpacked(question->request, NULL);
    free(question);
    sti_work_end(pending);
}

static void on_counted(void *arg, const Streamit__Internal__LossResponse *response)
{
    struct question *question = arg;

    broker_peer_respond(question->broker, question->incoming, &response->base);
    question_free(question);
}

static void question_run(struct sti_task *task)
{
    struct question *question = STI_CONTAINER_OF(task, struct question, task);
    struct sti_peer_incoming *incoming = question->incoming;
    struct broker *broker = question->broker;

    question->request = broker_peer_unpack(&streamit__internal__loss_request__descriptor,
                                           incoming->request, incoming->request_count);
    bool is_valid = question->request != NULL;
    for (size_t i = 0; is_valid && i < question->request->n_rules; i++) {
        is_valid = rule_is_valid(question->request->rules[i]);
    }

    int rc = is_valid ? broker_node_check_serving(broker, NULL) : STI_E_INVALID_ARGUMENT;
    if (rc != STI_OK) {
        sti_peer_of(&broker->cluster->peer)->respond(incoming, rc, NULL, NULL, 0);
        question_free(question);
        return;
    }

    count_here(broker, incoming->method, question->request, on_counted, question);
}

void broker_losses_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct question *question = xmalloc(sizeof *question);

    *question = (struct question){.task.run = question_run, .broker = broker, .incoming = incoming};
    sti_work_begin(broker->losses->pending);
    broker->host->post(broker->host->ctx, &question->task);
}
