/* verification.c -- carries the question of a leader to the coordinator of its producer, and back. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/transactions/shard.h"
#include "streamit/internal/control.pb-c.h"

enum {
    TIMEOUT_MS = TXN_ANSWER_US / 1000 + TXN_TICK_US / 1000,
    QUESTION_BYTES = 4096 /* with its join, and its request on either node */
};

/* Complete a question. To a producer, any failure to reach the coordinator is UNAVAILABLE. */
static void complete(struct brk_verification *q, int status, const struct sti_err *err)
{
    bool verdict = status == STI_OK || status == STI_E_FENCED || status == STI_E_UNKNOWN_PRODUCER ||
                   status == STI_E_NO_TRANSACTION || status == STI_E_CONCURRENT_TRANSACTIONS ||
                   status == STI_E_RESOURCE_EXHAUSTED || status == STI_E_THROTTLED;
    if (q->account != NULL) {
        pool_give(q->account, QUESTION_BYTES);
        pool_close(q->account);
    }
    q->status = status;
    if (status != STI_OK) {
        q->status =
            sti_err_set(&q->err, verdict ? status : STI_E_UNAVAILABLE, "%s%.200s",
                        verdict ? "" : "no answer from the transaction coordinator: ",
                        err != NULL && err->msg[0] != '\0' ? err->msg : sti_status_text(status));
    }
    q->done(q);
}

static void answered_here(struct txn_request *request)
{
    complete(request->question, request->err.code, &request->err);
    free(request);
}

static void ask_here(struct broker *broker, struct brk_verification *q)
{
    struct txn_request *request = calloc(1, sizeof *request);
    if (request == NULL) {
        complete(q, STI_E_NO_MEMORY, NULL);
        return;
    }
    *request = (struct txn_request){.broker = broker,
                                    .question = q,
                                    .asker = brk_verification_request(q),
                                    .done = answered_here};
    txn_submit(request, (int32_t)(q->producer_id % PRODUCER_ID_COORDINATORS));
}

static void answered_there(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct brk_verification *q = call->user;
    Streamit__Internal__QuestionAnswer *m =
        status != STI_OK ? NULL
                         : brk_peer_unpack(&streamit__internal__question_answer__descriptor,
                                           call->response, call->response_count);
    if (m != NULL) {
        q->number = m->number;
        q->outcome = m->outcome;
        q->left_ms = m->left_ms;
        q->owner = m->owner;
    }
    complete(q, status == STI_OK && m == NULL ? STI_E_NO_MEMORY : status, err);
    streamit__internal__question_answer__free_unpacked(m, NULL);
    free(call);
}

static void ask_there(struct broker *broker, struct brk_verification *q, int32_t node)
{
    Streamit__Internal__Question m = STREAMIT__INTERNAL__QUESTION__INIT;
    struct sti_peer_call *call = malloc(sizeof *call);
    const struct sti_request asker = brk_verification_request(q);
    m.principal = q->principal;
    m.client_id = q->client_id;
    m.peer = q->peer;
    m.kind = q->kind;
    m.producer_id = q->producer_id;
    m.epoch = q->epoch;
    m.transactional_id = q->id;
    m.must_be_added = q->must_be_added;
    m.topic_id =
        (ProtobufCBinaryData){.len = sizeof q->joined.topic_id, .data = q->joined.topic_id};
    m.partition = q->joined.partition;
    m.leader_epoch = q->joined.leader_epoch;
    m.added = q->joined.added;
    m.is_volatile = q->joined.is_volatile;
    if (call != NULL) {
        *call = (struct sti_peer_call){
            .timeout_ms = TIMEOUT_MS, .method = "question", .done = answered_there, .user = q};
    }
    if (call == NULL || !txn_relay(broker, node, client_key_of(&asker), call, &m.base)) {
        free(call);
        complete(q, STI_E_UNAVAILABLE, NULL);
    }
}

/* Charge a question to its client: it outlives a batch that times out. */
static int admit(struct broker *broker, struct brk_verification *q, struct sti_err *err)
{
    const struct sti_request asker = brk_verification_request(q);
    char owner[CLIENT_NAME_SIZE];
    client_name_of(&asker, owner);
    struct pool_account *account = pool_open(&broker->transactions->questions, owner);
    if (account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    enum pool_verdict verdict = pool_check(account, QUESTION_BYTES, 0);
    if (verdict != POOL_OK) {
        int rc = pool_refusal(account, verdict, STI_E_THROTTLED, err);
        pool_close(account);
        return rc;
    }
    pool_force(account, QUESTION_BYTES);
    q->account = account;
    return STI_OK;
}

void brk_transactions_ask(struct broker *broker, struct brk_verification *q)
{
    struct sti_err err;
    if (q->kind == BRK_ASK_JOIN && admit(broker, q, &err) != STI_OK) {
        complete(q, err.code, &err);
        return;
    }
    const struct cat_image *image = cat_get(broker->catalog);
    const struct cat_topic *journal = cat_find(image, CAT_TRANSACTIONS_TOPIC);
    const struct cat_topic *topic = cat_find_id(image, q->joined.topic_id);
    int32_t index = (int32_t)(q->producer_id % PRODUCER_ID_COORDINATORS);
    int32_t node = journal != NULL && index < journal->partition_count
                       ? journal->partitions[index].leader
                       : -1;
    if (topic != NULL && q->joined.partition < topic->partition_count) {
        q->joined.added = topic->partitions[q->joined.partition].added;
    } else if (q->kind == BRK_ASK_JOIN) {
        node = -1; /* the partition is opened before its image is published */
    }
    cat_unref(image);
    if (node < 0) {
        complete(q, STI_E_UNAVAILABLE, NULL);
    } else if (node == broker->host->node->node_id) {
        ask_here(broker, q);
    } else {
        ask_there(broker, q, node);
    }
}

/* The question of another node. */
struct incoming {
    struct brk_verification question;
    struct broker *broker;
    struct sti_peer_incoming *call;
};

static void served(struct brk_verification *q)
{
    struct incoming *in = STI_CONTAINER_OF(q, struct incoming, question);
    Streamit__Internal__QuestionAnswer m = STREAMIT__INTERNAL__QUESTION_ANSWER__INIT;
    m.number = q->number;
    m.outcome = q->outcome;
    m.left_ms = q->left_ms;
    m.owner = q->owner;
    if (q->status == STI_OK) {
        brk_peer_reply(in->broker, in->call, &m.base);
    } else {
        sti_peer_of(&in->broker->cluster->peer)->respond(in->call, q->status, &q->err, NULL, 0);
    }
    free(in);
}

void brk_transactions_serve_question(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__Question *m = brk_peer_unpack(&streamit__internal__question__descriptor,
                                                      incoming->request, incoming->request_count);
    bool valid = m != NULL && m->topic_id.len == 16 && m->partition >= 0 &&
                 producer_id_is_transactional(m->producer_id);
    struct incoming *in = valid ? malloc(sizeof *in) : NULL;
    if (in == NULL) {
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
    } else {
        *in = (struct incoming){.question = {.kind = m->kind,
                                             .producer_id = m->producer_id,
                                             .epoch = m->epoch,
                                             .joined = {.partition = m->partition,
                                                        .leader_epoch = m->leader_epoch,
                                                        .added = m->added,
                                                        .is_volatile = m->is_volatile != 0},
                                             .must_be_added = m->must_be_added != 0,
                                             .done = served},
                                .broker = broker,
                                .call = incoming};
        memcpy(in->question.joined.topic_id, m->topic_id.data, m->topic_id.len);
        (void)snprintf(in->question.id, sizeof in->question.id, "%s", m->transactional_id);
        (void)snprintf(in->question.principal, sizeof in->question.principal, "%s", m->principal);
        (void)snprintf(in->question.client_id, sizeof in->question.client_id, "%s", m->client_id);
        (void)snprintf(in->question.peer, sizeof in->question.peer, "%s", m->peer);
        ask_here(broker, &in->question);
    }
    streamit__internal__question__free_unpacked(m, NULL);
}
